const __vite__mapDeps=(i,m=__vite__mapDeps,d=(m.f||(m.f=["assets/plot-CRG81d8d.js","assets/index-Cvq6sgol.js","assets/index-CL6s3OXZ.css","assets/plot-Saz_VHki.css"])))=>i.map(i=>d[i]);
import{I as _,_ as o}from"./index-Cvq6sgol.js";const t=_(()=>o(()=>import("./plot-CRG81d8d.js"),__vite__mapDeps([0,1,2,3])));export{t as C};
