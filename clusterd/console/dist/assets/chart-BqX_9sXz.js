const __vite__mapDeps=(i,m=__vite__mapDeps,d=(m.f||(m.f=["assets/plot-CiIF2Vpb.js","assets/index-BJ2TA6Hy.js","assets/index-CL6s3OXZ.css","assets/plot-Saz_VHki.css"])))=>i.map(i=>d[i]);
import{I as _,_ as o}from"./index-BJ2TA6Hy.js";const t=_(()=>o(()=>import("./plot-CiIF2Vpb.js"),__vite__mapDeps([0,1,2,3])));export{t as C};
