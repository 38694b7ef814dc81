const __vite__mapDeps=(i,m=__vite__mapDeps,d=(m.f||(m.f=["assets/plot-4jgYvK9z.js","assets/index-DLqOdmNg.js","assets/index-BerM0Mna.css","assets/plot-Saz_VHki.css"])))=>i.map(i=>d[i]);
import{y as _,_ as o}from"./index-DLqOdmNg.js";const t=_(()=>o(()=>import("./plot-4jgYvK9z.js"),__vite__mapDeps([0,1,2,3])));export{t as C};
