const __vite__mapDeps=(i,m=__vite__mapDeps,d=(m.f||(m.f=["assets/plot-CRhJ9c8F.js","assets/index-BOg-FkXl.js","assets/index-CL6s3OXZ.css","assets/plot-Saz_VHki.css"])))=>i.map(i=>d[i]);
import{I as _,_ as o}from"./index-BOg-FkXl.js";const t=_(()=>o(()=>import("./plot-CRhJ9c8F.js"),__vite__mapDeps([0,1,2,3])));export{t as C};
